"""`etcdpyctl edit`, which changes one value in the user's editor.

command     reads the key, writes it unless another client has, and reports; read it first
draft       the private file, which is kept if its text could not be written
editor      finds and runs the editor
"""

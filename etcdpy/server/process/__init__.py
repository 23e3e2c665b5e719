"""What concerns the whole process in which a member runs.

descriptors         divides the file descriptors among clients, peers and files
heap                returns freed memory to the system
processors          determines how many CPUs the process may use
exception_handler   handles uncaught exceptions, warnings and failed memory allocations
"""

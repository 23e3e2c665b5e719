"""The start of a container, which prepares the environment for `cli`.

entry_point     sets the image's defaults, and runs the server or another program; read it first
volume_choice   chooses the default data directory
compose         derives the settings of a member of `docker-compose.yml`
member_files    the paths of such a member's certificates
clone_memory    keeps a Compose cluster on the volumes that its clone has used
legacy          starts a Compose member on the data of 0.9.0
"""

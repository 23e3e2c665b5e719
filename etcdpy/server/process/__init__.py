"""What concerns the whole process in which a member runs.

descriptors         divides the file descriptors among clients, peers and files
heap                returns freed memory to the system
late_modules        keeps the sources of the modules that are imported on demand
processors          determines how many CPUs the process may use
exception_handler   handles uncaught exceptions, warnings and failed memory allocations
"""

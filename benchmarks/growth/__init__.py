"""Measures how CPU time and memory grow with the size of a request, and with repetitions."""

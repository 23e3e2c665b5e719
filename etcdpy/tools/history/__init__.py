"""Reads what a cluster still has of its past revisions.

keys            reads the selected keys at a revision; read it first
past_events     reads the events between two revisions, with watches
cluster         searches those events for the newest changes
changes         the rows of such a search, and a collector that keeps only the newest ones
evidence        checks that an archive or a snapshot has this cluster's past
"""

"""Copies or moves keys, and undoes that.

comparison      fills the plan of a run, or of its undo; read it first
plan            stores writes with their leases and partners
writer          handles the conflicts that the plan's watch cannot see
"""

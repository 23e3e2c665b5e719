"""Changes which members vote. `cluster` reads them, `plan` chooses the steps, and `runner` takes those."""

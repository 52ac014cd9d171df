"""The state tree, its tables and the pending changes of a block. Start at `workspace.Workspace`."""

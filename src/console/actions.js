// Conveniences for the action forms, which also work without scripts.

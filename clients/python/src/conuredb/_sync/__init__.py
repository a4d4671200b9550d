"""The blocking client. It never uses an event loop."""

"""The framework for declaring commands: flags, help, examples, completion and errors."""

"""The command-line interface. `main` lists the commands, and each subpackage implements a group of commands."""

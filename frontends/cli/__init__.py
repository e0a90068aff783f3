"""The command-line interface. `main` lists the commands, and each subpackage contains a group of related ones."""

"""How members find and greet each other."""

"""Small types that both sides of lending use. They import nothing else from `lending.protocol`."""

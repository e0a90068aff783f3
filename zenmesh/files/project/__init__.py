"""A lender's own project, to which other swarms request changes. Its owner takes the role of a borrower."""

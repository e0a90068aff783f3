"""Tasks that run after other tasks or compare their results, and plans made of such tasks."""

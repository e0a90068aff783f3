"""Shared tasks: the fleet as a borrower of its own, which the leader among its voters runs.

`host` runs the borrower (`borrower`) and logs its state (`entries`). Voters keep the finished tasks (`replica`),
saved progress (`directories`) and files (`task_files`, `file_repair`). Lenders follow the leader (`lenders`).
"""

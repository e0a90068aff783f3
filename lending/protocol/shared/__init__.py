"""Shared tasks: the fleet as a borrower of its own, which the leader among its voters runs.

`host` runs the borrower (`borrower`) and logs its state (`entries`). Every voter keeps the finished tasks (`replica`)
and saved progress (`directories`), and every lender follows the leader (`lenders`).
"""

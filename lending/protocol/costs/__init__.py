"""The cost of using a model: prices, spending limits, and the ledger of usage.

The budgets of tasks are enforced by `borrower.scheduling.budgets` and `lender.metering`.
"""

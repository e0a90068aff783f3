"""The pure protocol of leases, tasks and migration. `application.py` adds its services to a node.

The two sides of a task never import each other:

    borrower/     this node's own tasks: their API, records, queue, steps and sessions
    lender/       this node's agents: who may lease them, and the runs on them

Features that are built on one or both sides:

    hosted/       requests to another swarm's hosted agent
    shared/       a fleet's shared tasks
    backups/      copies a borrower's tasks to its backups
    migration/    moves runs and conversations between lenders
    plans/        tasks that depend on other tasks, or compare their results
    copies/       disk quotas for the data that tasks leave behind, and its deletion
    directory/    which swarm offers which agents
    coding/       conversations, steering, change requests and reviews, for coding agents
    reports/      the status of all members

Declarations and components that both sides use:

    commands/     the API requests of clients
    messages/     the messages between nodes
    effects/      the node's instructions to its runtime, and the runtime's reports
    transfers/    sends directories between nodes
    schemas/      the input and result types of typed agents
    costs/        prices, spending limits and the usage ledger
    common/       small shared types
"""

"""The borrower's services, which store this node's tasks and get them run.

    api/             handles clients' requests about tasks, and builds the replies
    records/         the stored form of a task, and the journal and archive that hold it
    scheduling/      the queue, state transitions, retries, deadlines and budgets
    leases/          obtains agents: offers, the choice of a lender, leases and bookings
    monitoring/      metrics, log fields and notifications

The borrower's side of what a running task can do:

    steps/           `task.step`, `task.once`, `task.call` and `task.start`
    questions/       `task.ask` and named sleeps
    mailbox/         `task.receive`
    sessions/        `task.session`, and the order of a session's tasks
    streams/         `task.write`
    task_socket/     calls to shared memory, topics and subtasks

The services that only coding agents need are in `lending.protocol.coding.borrower`.
"""

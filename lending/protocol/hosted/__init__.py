"""Hosted agents: a request from another swarm becomes the owner's own task.

    caller's task ──HOSTED_REQUEST──► owner's task, with its own steps, questions and subtasks
                  ◄──HOSTED_REPORT───

`caller` chooses an owner once for each key (`choices`), and `mirror` copies that owner's reports into the caller's
task. `owner` answers the requests, `admission` decides which become tasks, and `views` selects what a caller may see.
`uploads` fetches their files first.
`late_costs` follows what a request spends after its end, and `deadlocks` finds agents that wait for each other.
"""

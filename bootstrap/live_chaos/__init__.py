"""Runs a federation of real processes and injects faults from outside: `zenmesh chaos live`.

    plans ──► stories ──► cluster ──► swarms (zenmesh processes) on networks: namespaces (lans) or loopback (relays)
                             └──────► writers, sightings ──► evidence ──► checks ──► violations

Nothing here looks inside a node. A story applies faults to the processes and the network while writers keep writing.
The evidence is what a user can see: the control API, the trace files, exit codes and memory use. The checks are pure
functions of that evidence.
"""

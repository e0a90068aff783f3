"""Runs a federation of real processes and injects faults from outside: `zenmesh chaos live`.

    plans ──► stories ──► stage ──► swarms (zenmesh processes)  on  grounds: namespaces (lans) or loopback (relays)
                            └─────► writers, sightings ──► evidence ──► checks ──► what broke

Nothing here looks inside a node. A story applies faults to the processes and the network while writers keep writing.
The evidence is what a user can see: the control API, the trace files, exit codes and memory use. The checks are pure
functions of that evidence.
"""

"""Lets any machine of a fleet use its shared tasks, by forwarding API operations to the leader.

    Shared(operation) ──► forwarding ──SHARED_CALL──► serving ──► the fleet's borrower
                                     ◄─SHARED_REPLY──

The leader sends these messages to itself too, so its own clients take the same path.
"""

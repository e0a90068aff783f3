"""The services that only coding agents need. As elsewhere, the two sides never import each other.

borrower/    conversations, steering, standbys, and the requester's side of change requests
lender/      the state kept for conversations, steering, standbys, and the reviews of this node's projects
directory/   questions and change requests to other swarms' projects
"""

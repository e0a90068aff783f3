"""`zenmesh a2a`: serves agents over the Agent2Agent protocol. The node stores every task."""

"""The lender's directories: each agent's workspace, and the files kept between tasks and across restarts."""

"""The lender's own projects, which its coding agents read (`lend --knows`) or change (`lend --works-on`)."""

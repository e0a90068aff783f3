"""Names the upgrade step for scripts that still run `python -m bootstrap.cli`."""

if __name__ == "__main__":
    raise SystemExit("`python -m bootstrap.cli` was removed in 0.12: run `zenmesh` instead")

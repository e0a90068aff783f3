"""The deterministic simulator: virtual time, hosts, disks and links under the real node and the real store."""

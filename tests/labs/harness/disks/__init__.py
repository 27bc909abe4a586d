"""Hosts with disks that lose power or fail, and real databases on them."""

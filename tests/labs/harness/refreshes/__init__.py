"""What refreshes of standby copies cost, and a judge of their content."""

"""All that labs share. A lab imports from here, and never from another lab."""

"""Real applications for labs: WordPress, Gitea and a Django shop. `fixtures.py` hands them out."""

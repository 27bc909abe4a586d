pytest_plugins = ["harness.fixtures", "harness.applications.fixtures"]

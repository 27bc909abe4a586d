#!/bin/bash
# Always makes the checks that the official script calls --connect and --innodb_initialized.
query="SELECT support FROM information_schema.engines WHERE engine = 'InnoDB'"
mariadb --host 127.0.0.1 --user healthcheck --skip-column-names --execute "$query" | grep -qE 'YES|DEFAULT'

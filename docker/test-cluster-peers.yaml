# This file changes nothing, because test-cluster.yaml has the peers' network itself. It exists for
# commands that name both files.
services: {}

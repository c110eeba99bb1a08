"""Tests of the deployment files: see docs/internals/deployment-tests.md.

Each host has its own namespaces, and no link to the machine's network. Only the packages and logs/
remain afterwards, unless `--keep` leaves the hosts up, with their copy of the project:

    make test-deploy ARGS="--keep kubernetes-nodes"
    export TESTBED=build/testbed
    tests/testbeds/deploy/testbed.sh on control kubectl get nodes
    tests/testbeds/deploy/testbed.sh down

All hosts share the machine's cores. The two `units` tests run last, because a `shared://` server on
saturated cores can start too slowly to keep its sessions.
"""

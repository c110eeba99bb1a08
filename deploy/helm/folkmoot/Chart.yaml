apiVersion: v2
name: folkmoot
description: Distributed locks, elections, maps and queues, replicated with Raft
type: application
kubeVersion: ">=1.29.0-0"
keywords: [coordination, locks, raft]
# `python -m tools.chart` copies these from the package.
version: 0.11.0
appVersion: "0.11.0"

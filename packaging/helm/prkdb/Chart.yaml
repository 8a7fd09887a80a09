apiVersion: v2
name: prkdb
description: "Event streaming database: keys and streams in one replicated log"
type: application
version: 0.2.0
appVersion: 0.2.0
# Pods count from 1, and read their number from a label.
kubeVersion: ">=1.31.0-0"

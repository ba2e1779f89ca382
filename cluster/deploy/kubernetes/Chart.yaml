apiVersion: v2
name: balsa
description: Replicated SQLite for Node services
# The chart and the image are released together.
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.30.0-0"

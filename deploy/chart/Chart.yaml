apiVersion: v2
name: odradek
description: Controllers and brokers of Odradek, which speaks Apache Kafka's protocol
type: application
# `deploy/package chart` writes the workspace's version into both.
version: 0.6.0
appVersion: "0.6.0"
# Node ids come from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
keywords: [kafka, streaming]

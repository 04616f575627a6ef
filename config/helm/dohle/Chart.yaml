apiVersion: v2
name: dohle
description: A cluster of dohle, a Kafka-compatible broker
type: application
version: 0.7.0
appVersion: "0.7.0"
# Brokers take their node id from the pod-index label.
kubeVersion: ">=1.28.0-0"

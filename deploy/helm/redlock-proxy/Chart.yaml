apiVersion: v2
name: redlock-proxy
description: Distributed locks for every Redis client, optionally with three Dragonfly primaries
type: application
version: 0.11.0
appVersion: 0.11.0
keywords: [redis, redlock, lock, proxy, dragonfly]

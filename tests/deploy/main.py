"""Tests of the Helm chart and the Kubernetes manifests: `make chart`, or `make chart ONLY=test_pods`.

Usage: main.py PROXY [TEST…], as the first process of new PID, mount and network namespaces.
"""

import os
import sys
import tempfile
import unittest

import cluster

if os.getpid() != 1:
    sys.exit("run these tests with `make chart`: they need namespaces of their own")
with tempfile.TemporaryDirectory() as tempfile.tempdir:
    cluster.prepare(proxy=sys.argv[1])
    unittest.main(module=None, argv=[sys.argv[0], "-v", *(sys.argv[2:] or ["test_chart", "test_pods"])])

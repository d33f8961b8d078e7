# One disruption budget for three primaries that the Dragonfly operator runs, with one pod each.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: locks
spec:
  minAvailable: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: dragonfly
    matchExpressions:
      # The names of the three Dragonfly resources.
      - {key: app, operator: In, values: [locks-a, locks-b, locks-c]}

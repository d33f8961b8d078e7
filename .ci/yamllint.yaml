extends: default
# Helm's templates are not YAML until they are rendered.
ignore: [deploy/helm/*/templates]
rules:
  # `on` is a key of GitHub's workflows.
  truthy: {check-keys: false}
  line-length: {max: 120}
  document-start: disable
  # The template comments out its defaults as `#key: value`, so that they stand apart from their descriptions.
  comments:
    min-spaces-from-content: 1
    ignore: config/redlock-proxy.yaml
  comments-indentation:
    ignore: config/redlock-proxy.yaml

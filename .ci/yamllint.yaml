extends: default
# Helm's templates are not YAML until they are rendered.
ignore: [deploy/helm/*/templates]
rules:
  # `on` is a key of GitHub's workflows.
  truthy: {check-keys: false}
  line-length: {max: 120}
  document-start: disable
  comments: {min-spaces-from-content: 1}

apiVersion: tekton.dev/v1
kind: Pipeline
metadata: {name: shout}
spec:
  params: [{name: word}]
  workspaces: [{name: shared}]
  results: [{name: text, value: $(tasks.read.results.text)}]
  tasks:
  - name: write
    workspaces: [{name: shared}]
    taskSpec:
      workspaces: [{name: shared}]
      results: [{name: file}]
      # Tekton stops a sidecar by changing its image.
      sidecars: [{name: server, image: 'addons.test/client:1'}]
      steps:
      - image: addons.test/tekton-shell:1
        script: |
          echo -n $(params.word) >$(workspaces.shared.path)/word
          echo -n word >$(results.file.path)
  - name: read
    workspaces: [{name: shared}]
    params: [{name: file, value: $(tasks.write.results.file)}]
    taskSpec:
      params: [{name: file}]
      workspaces: [{name: shared}]
      results: [{name: text}]
      steps:
      - image: addons.test/tekton-shell:1
        workingDir: $(workspaces.shared.path)
        script: tr a-z A-Z <$(params.file) >$(results.text.path)

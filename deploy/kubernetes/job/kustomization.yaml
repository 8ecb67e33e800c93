# A training job that gets a password from Hizo. It logs in with a token that Kubernetes creates for its pod, so it needs no other credential.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: ml
resources: [job.yaml, cronjob.yaml]
configMapGenerator:
  - name: hizo-ca
    files: [ca.pem] # replace this example by the CA from `hizo cluster init`
images:
  - name: train
    newName: registry.example.com/train
    newTag: "1"

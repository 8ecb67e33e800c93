# The job of job.yaml, every night. Each run has a new pod with a token of its own.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: train-nightly
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            hizo-client: "true" # the cluster's network policy requires this label
        spec:
          serviceAccountName: train
          automountServiceAccountToken: false
          enableServiceLinks: false
          restartPolicy: Never
          securityContext:
            runAsNonRoot: true
            runAsUser: 10002
            runAsGroup: 10002
            fsGroup: 10002
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: train
              image: train # your image, with the program hizo in it
              command: [hizo, run, --kubernetes, --as, ml, --env, "DB_PASSWORD=hizo://ml/db#password", --, python3, train.py]
              env:
                - {name: HIZO_ADDRS, value: "hizo.hizo.svc:7300"}
                - {name: HIZO_CACERT, value: /etc/hizo/ca.pem}
              resources:
                requests: {cpu: "1", memory: 1Gi}
                limits: {memory: 2Gi}
              securityContext:
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: hizo-token, mountPath: /var/run/secrets/hizo, readOnly: true}
                - {name: hizo-ca, mountPath: /etc/hizo, readOnly: true}
          volumes:
            - name: hizo-token
              projected:
                defaultMode: 0440
                sources:
                  - serviceAccountToken:
                      path: token
                      audience: hizo:00000000000000000000000000000000 # printed by `hizo auth issuer put`
                      expirationSeconds: 600 # the minimum; the token of a deleted pod logs in until it expires
            - name: hizo-ca
              configMap: {name: hizo-ca}

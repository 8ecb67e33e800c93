# Gives each node a name: hizo-0.hizo-peers. Nodes that are not ready have names too, because they must be reachable to be initialized and
# unsealed.
apiVersion: v1
kind: Service
metadata:
  name: hizo-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: hizo}
  ports:
    - {name: clients, port: 7300, targetPort: clients}
    - {name: peers, port: 7301, targetPort: peers}
---
# For clients: HIZO_ADDRS=hizo.hizo.svc:7300. The name gives the addresses of all ready nodes, and the client chooses one. With a single address
# for the service, clients could not see which node is dead.
apiVersion: v1
kind: Service
metadata:
  name: hizo
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: hizo}
  ports:
    - {name: clients, port: 7300, targetPort: clients}

members:
- id: n1
  peer_addr: 10.0.0.1:7301
  client_addr: 10.0.0.1:7300
  key_fingerprint: abababababababababababababababababababababababababababababababab
  seal_kind: pkcs11
  approved: true
  quarantined: false
  voter: true
  leader: true
  holds_share: true
  non_voter: false
  level: 1
  unreachable_ms: "0"
  applied_index: "0"
  lag_ms: "0"
  working: true
- id: node-two
  peer_addr: 10.0.0.2:7301
  client_addr: ""
  key_fingerprint: cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd
  seal_kind: software
  approved: false
  quarantined: true
  voter: false
  leader: false
  holds_share: false
  non_voter: false
  level: 1
  unreachable_ms: "0"
  applied_index: "0"
  lag_ms: "0"
  working: false

principal: user/алиса
disabled: false
created_unix: "1764000000"
roles:
- Auditor
- Operator
vault_roles: []

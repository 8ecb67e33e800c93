# Passwords of two etcd users, in turn. The administrator needs the role root.
login: {do: POST /v3/auth/authenticate, json: {name: "{admin.username}", password: "{admin.password}"}, take: {login.token: /token}}
admin: {Authorization: "{login.token}"}
check: {do: POST /v3/auth/user/get, json: {name: "{account.username}"}}
make: {do: POST /v3/auth/user/changepw, json: {name: "{new.username}", password: "{new.password}"}}
proof:
  do: POST /v3/auth/authenticate
  json: {name: "{key.username}", password: "{key.password}"}
  ok: ["200"]
  rejected: ["400 /message=etcdserver: authentication failed, invalid user ID or password"]
end: {do: POST /v3/auth/user/changepw, json: {name: "{old.username}", password: "{random}"}}

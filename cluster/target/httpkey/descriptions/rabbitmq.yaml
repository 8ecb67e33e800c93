# Passwords of two RabbitMQ users without tags, in turn. A PUT overwrites the tags; the target `rabbitmq` keeps them.
admin: {Basic: "{admin.username}:{admin.password}"}
check: {do: "GET /api/users/{account.username}", ok: ["200 /tags=[]"]}
make: {do: "PUT /api/users/{new.username}", json: {password: "{new.password}", tags: ""}}
proof:
  do: GET /api/whoami
  headers: {Basic: "{key.username}:{key.password}"}
  ok: ["200", "401 /reason=Not management user"]
  rejected: ["401 /reason=Login failed", "401 /reason=Not_Authorized"]
end: {do: "PUT /api/users/{old.username}", json: {password_hash: "", tags: ""}}

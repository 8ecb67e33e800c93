# Passwords of two users of MLflow's basic-auth app, in turn. The administrator needs is_admin.
admin: {Basic: "{admin.username}:{admin.password}"}
check: {do: "GET /api/2.0/mlflow/users/get?username={account.username}"}
make: {do: PATCH /api/2.0/mlflow/users/update-password, json: {username: "{new.username}", password: "{new.password}"}}
proof:
  do: GET /api/2.0/mlflow/users/get?username={key.username}
  headers: {Basic: "{key.username}:{key.password}"}
  ok: ["200"]
  rejected: ["401"]
end: {do: PATCH /api/2.0/mlflow/users/update-password, json: {username: "{old.username}", password: "{random}"}}

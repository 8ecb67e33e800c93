# Passwords of two users of Airflow 3 with the FAB auth manager, in turn. The administrator needs can_read and can_edit on Users.
login: {do: POST /auth/token, json: {username: "{admin.username}", password: "{admin.password}"}, take: {login.token: /access_token}}
admin: {Authorization: "Bearer {login.token}"}
check: {do: "GET /auth/fab/v1/users/{account.username}"}
make: {do: "PATCH /auth/fab/v1/users/{new.username}?update_mask=password", json: {password: "{new.password}"}}
proof: {do: POST /auth/token, json: {username: "{key.username}", password: "{key.password}"}, ok: ["201"], rejected: ["401"]}
end: {do: "PATCH /auth/fab/v1/users/{old.username}?update_mask=password", json: {password: "{random}"}}

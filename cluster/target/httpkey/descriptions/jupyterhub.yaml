# API tokens of a JupyterHub user. They have all rights of the user. The administrator is a service with the scope `tokens`.
admin: {Authorization: "token {admin.token}"}
make:
  do: POST /hub/api/users/{now.username}/tokens
  json: {note: "{name}"}
  take: {new.password: /token, new.id: /id}
proof: {do: GET /hub/api/user, headers: {Authorization: "token {key.password}"}, ok: ["200"], rejected: ["403"]}
end: {do: "DELETE /hub/api/users/{old.username}/tokens/{old.id}", ok: ["204", "404"]}
left: {do: "GET /hub/api/users/{now.username}/tokens", items: /api_tokens, name: /note, id: /id}

# Access tokens of Gitea. The token renews itself, so there is no administrator. The first token needs the scopes that are listed below.
admin: {Basic: "{now.username}:{now.password}"}
make:
  do: POST /api/v1/users/{now.username}/tokens
  json: {name: "{name}", scopes: ["write:user", "write:package", "write:repository"]}
  take: {new.password: /sha1, new.id: /id}
proof: {do: GET /api/v1/user, headers: {Authorization: "token {key.password}"}, ok: ["200"], rejected: ["401"]}
end: {do: "DELETE /api/v1/users/{old.username}/tokens/{old.id}", ok: ["204", "404"]}
left: {do: "GET /api/v1/users/{now.username}/tokens?limit=50", name: /name, id: /id, page: page}

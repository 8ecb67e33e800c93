# API keys of two database users of Weaviate, in turn. The administrator needs the permission update_users.
admin: {Authorization: "Bearer {admin.key}"}
make: {do: "POST /v1/users/db/{new.username}/rotate-key", take: {new.password: /apikey}}
proof: {do: GET /v1/users/own-info, headers: {Authorization: "Bearer {key.password}"}, ok: ["200"], rejected: ["401"]}
end: {do: "POST /v1/users/db/{old.username}/rotate-key"}

# API keys of an OpenAI service account, whose ID is the username. Tested against a fake only.
# The administrator's secret has an admin key in `key`, and the project's ID in `id`.
# New keys have no expiry, because jobs would be locked out while a rotation is paused.
url: https://api.openai.com
admin: {Authorization: "Bearer {admin.key}"}
make:
  do: POST /v1/organization/projects/{admin.id}/service_accounts/{now.username}/api_keys
  json: {name: "{name}"} # to restrict new keys, add scopes or spend_limit here in a copy of this file
  take: {new.password: /value, new.id: /id}
proof: {do: GET /v1/models, headers: {Authorization: "Bearer {key.password}"}, ok: ["200"], rejected: ["401"]}
end: {do: "DELETE /v1/organization/projects/{admin.id}/api_keys/{old.id}", ok: ["200", "404"]}
left: {do: "GET /v1/organization/projects/{admin.id}/api_keys?limit=100", items: /data, name: /name, id: /id, after: after}

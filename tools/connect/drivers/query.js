// Prints the result of a query with node-postgres: node query.js QUERY URL
const [query, connectionString] = process.argv.slice(2);
const client = new (require("pg").Client)({ connectionString });
client.connect().then(async () => {
  console.log((await client.query(query)).rows[0].result);
  await client.end();
});

// A worker (README.md) with node-vault.
const assert = require('node:assert/strict');
const { setTimeout: pause } = require('node:timers/promises');
const vault = require('node-vault')();
const [role, path] = process.argv.slice(2);

async function job() {
  await vault.approleLogin({ role_id: 'any', secret_id: 'any' });
  assert.ok((await vault.tokenLookupSelf()).data.ttl > 0);
  assert.deepEqual((await vault.read('ml/data/db/main')).data.data, { password: 's3cret', port: 5432 });
  for (; ; await pause(50)) console.log((await vault.read(`ml/data/${path}`)).data.data.n);
}

async function person() {
  assert.equal((await vault.health({ standbyok: true })).initialized, true);
  assert.equal((await vault.status()).sealed, false);
  await vault.userpassLogin({ username: 'alice', password: process.env.PASSWORD });
  assert.equal((await vault.tokenRenewSelf()).auth.client_token, vault.token);
  const other = `ml/data/${path}/other`;
  await vault.write(other, { data: { a: [1, null], b: 'ü' } });
  await vault.update(other, { data: { b: null, c: true } });
  assert.deepEqual((await vault.read(other)).data.data, { a: [1, null], c: true });
  assert.deepEqual((await vault.list(`ml/metadata/${path}`)).data.keys, ['other']);
  await vault.delete(other);
  await assert.rejects(vault.read(other), (e) => e.response.statusCode === 404);

  for (let n = 2; ; await pause(20)) {
    const put = await vault.write(`ml/data/${path}`, { data: { n: `${n}` }, options: { cas: n - 1 } }).catch((e) => {
      if (![undefined, 503, 409].includes(e.response?.statusCode)) throw e;
      console.error('repeating:', e.message);
    });
    if (!put) continue;
    assert.equal(put.data.version, n);
    console.log(`${n++}`);
  }
}

({ job, person })[role]();

package main

import (
	"strings"

	"github.com/alecthomas/kong"
)

// examples of commands, shown by --help and in docs/cli.md. TestHelpExamplesRun runs each of them.
var examples = map[string][]string{
	"cluster init": {
		"hizo cluster init --bootstrap /var/lib/hizo/bootstrap --operator @anna.pub --operator @ben.pub --threshold 2 --out ~/init",
	},
	"cluster join-token": {"hizo cluster join-token --node n2 --fingerprint $(cat identity-of-n2) --out ~/join-token"},
	"cluster unseal":     {"hizo --addrs 10.0.0.1:7300 cluster unseal --identity anna.key --share-file share-1.age"},
	"login": {
		"hizo login --user alice",
		"hizo login --workload train --secret-id-file ~/train.id --token-file ~/train.token",
	},
	"token renew": {"hizo token renew --ttl 8h"},
	"secret import": {
		"hizo secret import ml/app .env --dry-run",
		"hizo secret import ml/app .env",
		"hizo secret import ml/app-prod .env",
	},
	"secret export": {"hizo secret export ml/app --dotenv", "hizo secret export --out ~/all-secrets.json"},
	"secret set":    {"hizo secret set ml/app HF_TOKEN      # asks for the value"},
	"secret diff": {
		"hizo secret diff ml/app      # what the last version changed",
		"hizo secret diff ml/app ml/app-prod",
	},
	"secret put": {
		"hizo secret put ml/db password      # asks for the value",
		"hizo secret put ml/db username=@user.txt password=@password.txt",
	},
	"secret get":     {"hizo secret get ml/db --field password --reason 'login fails'"},
	"secret destroy": {"hizo secret destroy ml/db --version 1,2 --dry-run"},
	"role grant":     {"hizo role grant Auditor carol"},
	"user disable": {
		"hizo user disable dave            # lists what dave made, and asks",
		"hizo user disable dave --end policy/old-job",
		"hizo user disable dave --end all",
	},
	"workload secret-id": {"hizo workload secret-id train --out ~/train.id"},
	"cert issue":         {"hizo cert issue workload/train --cert ~/train.pem --key ~/train.key"},
	"issuer put": {
		"hizo issuer put github --github",
		"hizo issuer put k8s --url https://kubernetes.default.svc.cluster.local --keys jwks.json",
	},
	"slurm setup":     {"hizo slurm setup --url https://slurm.example --max-age 7d"},
	"binding put":     {`hizo binding put train-main --issuer github --workload train --match 'repository == "org/model"'`},
	"policy put":      {"hizo policy put train @train.cedar"},
	"policy who":      {"hizo policy who ml/db", "hizo policy who ml/db --with train.cedar"},
	"policy explain":  {"hizo policy explain workload/train inject ml/db"},
	"lease role put":  {"hizo lease role put ml/trainer --kind postgresql --admin ml/db-admin --option host=$PGHOST --option port=$PGPORT --option ca=@db-ca.pem --option database=train --option 'creation=GRANT readers TO {{name}}'"},
	"pipeline create": {"hizo pipeline create ml/train --identity train"},
	"pipeline check":  {"hizo pipeline check ml/train"},
	"pipeline env set": {
		"hizo pipeline env set ml/train PGPASSWORD=hizo://ml/db#password",
		"hizo pipeline env set ml/train API_KEY=sealed",
	},
	"pipeline key": {"hizo pipeline key ml/train -o train.pub"},
	"seal":         {"hizo seal --pipeline ml/train --name API_KEY --key train.pub --from key.txt"},
	"rotation set": {
		"hizo rotation set ml/db --cron '0 3 * * *' --target postgresql --option host=$PGHOST --option port=$PGPORT --option ca=@db-ca.pem --option database=train --option admin=ml/db-admin --option roles=train_a,train_b",
	},
	"s3-credentials": {"hizo s3-credentials ml/s3 --kubernetes      # after credential_process = in ~/.aws/config"},
	"run": {
		"hizo run -- python3 train.py      # with all variables of this workload's pipeline",
		"hizo run --env DB_PASSWORD=hizo://ml/db#password -- python3 train.py",
	},
	"agent":         {"hizo agent --config agent.yaml"},
	"audit who":     {"hizo audit who ml/db --since 30d"},
	"audit what":    {"hizo audit what workload/train --since yesterday --valid"},
	"audit search":  {"hizo audit search --resource ml/db --since 7d"},
	"audit verify":  {"hizo audit verify --trust init/trust log.jsonl"},
	"backup verify": {"hizo backup verify hizo.hizobackup --trust init/trust"},
}

// addExamples puts the examples into the help texts of their commands.
func addExamples(n *kong.Node) {
	if lines := examples[n.Path()]; lines != nil {
		n.Detail = "Examples:\n\n  " + strings.Join(lines, "\n  ") // indented, so not wrapped
	}
	for _, c := range n.Children {
		addExamples(c)
	}
}

package main

import (
	"strings"

	"github.com/alecthomas/kong"
)

// examples lists the example command lines that --help and the CLI reference show. Every command
// has an entry. TestHelpExamplesRun_Slow runs them in this order, both as written and with --json.
var examples = []struct {
	command string
	lines   []string
}{
	{"completion", []string{"hizo completion bash >~/hizo.bash"}},
	{"version", []string{"hizo version"}},
	{"operator keygen", []string{"hizo operator keygen -o ~/anna.key >anna.pub"}},
	{"cluster init", []string{
		"hizo cluster init --bootstrap bootstrap --key-holder @anna.pub --key-holder @ben.pub " +
			"--threshold 2 --out ~/init",
	}},
	{"cluster join-token", []string{
		"hizo cluster join-token --node n2 --fingerprint $(cat identity-of-n2) --out ~/join-token",
	}},
	{"cluster recover-access", []string{"hizo cluster recover-access --out ~/recovery-code"}},
	{"operator approve-access", []string{
		"hizo operator approve-access $RECOVERY_ID --identity ~/anna.key --share-file ~/init/share-1.age",
	}},
	{"operator shares", []string{"hizo operator shares --out ~/shares"}},
	{"operator confirm", []string{"hizo operator confirm --identity ~/anna.key"}},
	{"cluster seal", []string{"hizo cluster seal"}},
	{"cluster unseal", []string{"hizo cluster unseal --identity ~/anna.key --share-file ~/init/share-1.age"}},
	{"vault create", []string{"hizo vault create ml"}},
	{"vault delegate", []string{"hizo vault delegate vision --quota 20% --allow 10.7.0.0/16"}},
	{"vault list", []string{"hizo vault list"}},
	{"user create", []string{"hizo user create carol      # asks for a password"}},
	{"user password", []string{"hizo user password carol"}},
	{"role grant", []string{
		"hizo role grant Auditor carol",
		"hizo role grant SecurityEngineer carol --vault vision",
		"hizo role grant Writer carol --vault ml --path keys",
	}},
	{"role list", []string{"hizo role list"}},
	{"user list", []string{"hizo user list"}},
	{"user show", []string{"hizo user show carol"}},
	{"user link", []string{"hizo user link carol --web https://hizo.example.com"}},
	{"auth sso put", []string{
		"hizo auth sso put --url $SSO_URL --client-id hizo --ca sso-ca.pem --allow-local --device-code",
	}},
	{"auth sso show", []string{"hizo auth sso show"}},
	{"auth sso list", []string{"hizo auth sso list"}},
	{"auth sso unbind", []string{"hizo auth sso unbind carol"}},
	{"auth sso delete", []string{"hizo auth sso delete"}},
	{"workload create", []string{"hizo workload create ml/train"}},
	{"workload secret-id", []string{"hizo workload secret-id ml/train --out ~/train.id"}},
	{"workload list", []string{"hizo workload list"}},
	{"workload show", []string{"hizo workload show ml/train"}},
	{"login", []string{
		"hizo login --user alice",
		"hizo login --workload ml/train --secret-id-file ~/train.id --token-file ~/train.token",
	}},
	{"whoami", []string{"hizo whoami"}},
	{"auth token renew", []string{"hizo auth token renew --ttl 8h"}},
	{"secret import", []string{
		"hizo secret import ml/app .env --dry-run",
		"hizo secret import ml/app .env",
		"hizo secret import ml/app-prod .env",
	}},
	{"secret export", []string{
		"hizo secret export ml/app --dotenv",
		"hizo secret export --out ~/all-secrets.json",
	}},
	{"secret put", []string{
		"hizo secret put ml/db password      # asks for the value",
		"hizo secret put ml/db username=@user.txt password=@password.txt",
	}},
	{"secret set", []string{"hizo secret set ml/app HF_TOKEN      # asks for the value"}},
	{"secret diff", []string{
		"hizo secret diff ml/app      # what the last version changed",
		"hizo secret diff ml/app ml/app-prod",
	}},
	{"secret unset", []string{"hizo secret unset ml/app HF_TOKEN"}},
	{"secret rollback", []string{"hizo secret rollback ml/app --version 1"}},
	{"secret edit", []string{"hizo secret edit ml/app"}},
	{"secret fields", []string{"hizo secret fields ml/app"}},
	{"secret annotate", []string{
		"hizo secret annotate ml/app HF_TOKEN --expires 2027-06-30",
		"hizo secret annotate ml/app --owner nlp-team --description 'Keys of the nightly training job'",
	}},
	{"secret get", []string{"hizo secret get ml/db --field password --reason 'login fails'"}},
	{"user passkey list", []string{"hizo user passkey list --user erin"}},
	{"user passkey verify", []string{"hizo user passkey verify $SEQUENCE"}},
	{"user passkey revoke", []string{"hizo user passkey revoke $PASSKEY_ID --user erin"}},
	{"secret list", []string{"hizo secret list ml"}},
	{"secret versions", []string{"hizo secret versions ml/db"}},
	{"secret delete", []string{"hizo secret delete ml/db --version 1"}},
	{"secret undelete", []string{"hizo secret undelete ml/db --version 1"}},
	{"secret destroy", []string{
		"hizo secret destroy ml/db --version 1,2 --dry-run", "hizo secret destroy ml/db --all --dry-run",
	}},
	{"secret watch", []string{"hizo secret watch ml --limit 1      # waits for the next change"}},
	{"secret consumers", []string{"hizo secret consumers ml/db"}},
	{"search", []string{"hizo search db --kind secret"}},
	{"vault share add", []string{"hizo vault share add ml/db --with vision"}},
	{"vault share list", []string{"hizo vault share list"}},
	{"vault share remove", []string{"hizo vault share remove ml/db --with vision"}},
	{"vault set", []string{"hizo vault set ml --max-age 90d"}},
	{"vault delete", []string{"hizo vault delete scratch"}},
	{"vault rotate-key", []string{"hizo vault rotate-key ml"}},
	{"auth cert issue", []string{"hizo auth cert issue workload/ml/train --cert ~/train.pem --key ~/train.key"}},
	{"auth issuer put", []string{
		"hizo auth issuer put github --github",
		"hizo auth issuer put k8s --url https://kubernetes.default.svc.cluster.local --keys jwks.json",
	}},
	{"auth issuer list", []string{"hizo auth issuer list"}},
	{"auth issuer show", []string{"hizo auth issuer show k8s"}},
	{"auth binding put", []string{
		`hizo auth binding put ml/train-main --issuer github --workload train --match 'repository == "org/model"'`,
		"hizo auth binding put ml/pod --issuer k8s --workload train --match kubernetes.io.namespace=ml",
	}},
	{"auth binding list", []string{"hizo auth binding list"}},
	{"auth binding show", []string{"hizo auth binding show ml/pod"}},
	{"auth binding test", []string{"hizo auth binding test ml/pod --workload-token ~/pod.jwt"}},
	{"policy put", []string{"hizo policy put train @train.cedar"}},
	{"policy list", []string{"hizo policy list"}},
	{"policy show", []string{"hizo policy show train"}},
	{"policy explain", []string{"hizo policy explain workload/ml/train inject ml/db"}},
	{"policy who", []string{"hizo policy who ml/db", "hizo policy who ml/db --with train.cedar"}},
	{"config export", []string{"hizo config export ml >~/ml.yaml"}},
	{"config schema", []string{"hizo config schema >~/hizo.schema.json"}},
	{"config check", []string{"hizo config check ~/ml.yaml"}},
	{"config plan", []string{"hizo config plan ~/ml.yaml"}},
	{"config apply", []string{"hizo config apply ~/ml.yaml --prune"}},
	{"lease role put", []string{
		"hizo lease role put ml/trainer --kind postgresql --admin ml/db-admin --option host=$PGHOST " +
			"--option port=$PGPORT --option ca=@db-ca.pem --option database=train " +
			"--option 'creation=GRANT readers TO {{name}}'",
	}},
	{"lease role list", []string{"hizo lease role list ml"}},
	{"lease role show", []string{"hizo lease role show ml/trainer"}},
	{"lease show", []string{"hizo lease show $LEASE_ID"}},
	{"lease list", []string{"hizo lease list --role ml/trainer"}},
	{"lease renew", []string{"hizo lease renew $LEASE_ID --ttl 1h"}},
	{"lease revoke", []string{"hizo lease revoke --role ml/trainer"}},
	{"lease failed list", []string{"hizo lease failed list"}},
	{"lease failed retry", []string{"hizo lease failed retry --all"}},
	{"lease failed clear", []string{"hizo lease failed clear --all --yes"}},
	{"upstream put", []string{
		"hizo upstream put ml/warehouse --kind postgresql --secret ml/db --option host=$PGHOST " +
			"--option port=$PGPORT --option ca=@db-ca.pem --option database=train",
	}},
	{"upstream check", []string{"hizo upstream check ml/warehouse"}},
	{"upstream list", []string{"hizo upstream list ml"}},
	{"upstream show", []string{"hizo upstream show ml/warehouse"}},
	{"pipeline create", []string{"hizo pipeline create ml/train --identity train"}},
	{"pipeline list", []string{"hizo pipeline list ml"}},
	{"pipeline check", []string{"hizo pipeline check ml/train"}},
	{"pipeline env set", []string{
		"hizo pipeline env set ml/train PGPASSWORD=hizo://ml/db#password",
		"hizo pipeline env set ml/train API_KEY=encrypted",
	}},
	{"pipeline show", []string{"hizo pipeline show ml/train"}},
	{"pipeline allow", []string{"hizo pipeline allow ml/train user/carol group/researchers workload/ml/evaluate"}},
	{"pipeline disallow", []string{"hizo pipeline disallow ml/train user/carol workload/ml/evaluate"}},
	{"pipeline set", []string{"hizo pipeline set ml/train --offline 1h"}},
	{"pipeline key", []string{"hizo pipeline key ml/train -o train.pub"}},
	{"pipeline encrypt", []string{
		"hizo pipeline encrypt --pipeline ml/train --name API_KEY --key train.pub --from key.txt",
	}},
	{"pipeline reencrypt", []string{"hizo pipeline reencrypt job.env --dry-run"}},
	{"auth id-token setup", []string{"hizo auth id-token setup --url https://id.example.com --publisher ml/train"}},
	{"auth id-token publish", []string{"hizo auth id-token publish ~/www"}},
	{"auth id-token show", []string{"hizo auth id-token show"}},
	{"auth id-token allow", []string{"hizo auth id-token allow ml/train sts.amazonaws.com"}},
	{"auth id-token disallow", []string{"hizo auth id-token disallow ml/train sts.amazonaws.com"}},
	{"auth id-token rotate", []string{"hizo auth id-token rotate"}},
	{"auth id-token delete", []string{"hizo auth id-token delete"}},
	{"rotation set", []string{
		"hizo rotation set ml/db --cron '0 3 * * *' --target postgresql --option host=$PGHOST " +
			"--option port=$PGPORT --option ca=@db-ca.pem --option database=train --option admin=ml/db-admin " +
			"--option roles=train_a,train_b",
		"hizo rotation set ml/db --grace 1h",
	}},
	{"rotation test", []string{"hizo rotation test ml/db"}},
	{"rotation run", []string{"hizo rotation run ml/db --wait", "hizo rotation run ml/db --now"}},
	{"rotation list", []string{"hizo rotation list ml"}},
	{"rotation status", []string{"hizo rotation status ml/db"}},
	{"rotation history", []string{"hizo rotation history ml/db"}},
	{"rotation pause", []string{"hizo rotation pause ml/db"}},
	{"rotation resume", []string{"hizo rotation resume ml/db"}},
	{"scan", []string{
		"hizo scan --vault ml train.py",
		"hizo scan --vault ml - <train.py      # at a terminal, asks for a text to look up",
	}},
	{"run", []string{
		"hizo run -- python3 train.py      # with all variables of this workload's pipeline",
		"hizo run --env DB_PASSWORD=hizo://ml/db#password -- python3 train.py",
	}},
	{"agent", []string{"hizo agent --config agent.yaml"}},
	{"gateway", []string{"hizo gateway --listen :8200 --tls-cert tls.crt --tls-key tls.key"}},
	{"integration s3-credentials", []string{
		"hizo integration s3-credentials ml/s3 --kubernetes      " +
			"# after credential_process = in ~/.aws/config",
	}},
	{"integration slurm setup", []string{"hizo integration slurm setup --url https://slurm.example --max-age 7d"}},
	{"integration copy-client", []string{"hizo integration copy-client ."}},
	{"status", []string{"hizo status"}},
	{"audit tail", []string{"hizo audit tail -n 5"}},
	{"audit who", []string{"hizo audit who ml/db --since 30d"}},
	{"audit what", []string{"hizo audit what workload/ml/train --since yesterday --valid"}},
	{"audit search", []string{"hizo audit search --resource ml/db --since 7d"}},
	{"audit checkpoint", []string{"hizo audit checkpoint"}},
	{"audit checker", []string{"hizo audit checker -o checker.html"}},
	{"audit export", []string{"hizo audit export -o log.jsonl"}},
	{"audit verify", []string{"hizo audit verify --trust init/trust log.jsonl"}},
	{"audit report", []string{"hizo audit report ml --since 90d --trust init/trust -o report.html -o report.csv"}},
	{"audit prove", []string{"hizo audit prove 1"}},
	{"audit sink test", []string{
		"hizo audit sink test siem --kind https --option url=$SIEM_URL --option ca=@siem-ca.pem " +
			"--credential-file ~/siem.token",
	}},
	{"audit sink put", []string{
		"hizo audit sink put siem --kind https --option url=$SIEM_URL --option ca=@siem-ca.pem " +
			"--credential-file ~/siem.token",
	}},
	{"audit sink list", []string{"hizo audit sink list"}},
	{"audit sink confirm", []string{"hizo audit sink confirm $CHANGE_ID"}},
	{"audit sink cancel", []string{"hizo audit sink cancel $CHANGE_ID"}},
	{"audit sink status", []string{"hizo audit sink status siem"}},
	{"audit sink resend", []string{"hizo audit sink resend siem --from 10 --to 20"}},
	{"audit sink delete", []string{"hizo audit sink delete siem"}},
	{"audit retention set", []string{"hizo audit retention set --keep 90d"}},
	{"audit retention show", []string{"hizo audit retention show"}},
	{"backup create", []string{"hizo backup create"}},
	{"backup list", []string{"hizo backup list"}},
	{"backup verify", []string{"hizo backup verify hizo.hizobackup --trust init/trust"}},
	{"pipeline revoke-encrypted", []string{"hizo pipeline revoke-encrypted ml/train $(cat key.enc)"}},
	{"pipeline env unset", []string{"hizo pipeline env unset ml/train API_KEY"}},
	{"auth token revoke", []string{"hizo auth token revoke user/carol"}},
	{"role revoke", []string{"hizo role revoke Auditor carol"}},
	{"user disable", []string{
		"hizo user disable dave            # lists what dave created, and asks",
		"hizo user disable dave --revoke policy/old-job",
		"hizo user disable dave --revoke all",
	}},
	{"user enable", []string{"hizo user enable dave"}},
	{"user stop", []string{"hizo user stop dave --reason 'stolen laptop'"}},
	{"workload disable", []string{"hizo workload disable ml/evaluate"}},
	{"workload enable", []string{"hizo workload enable ml/evaluate"}},
	{"workload stop", []string{"hizo workload stop ml/evaluate --reason 'leaked token' --since 7d"}},
	{"auth binding delete", []string{"hizo auth binding delete ml/pod"}},
	{"auth issuer delete", []string{"hizo auth issuer delete k8s"}},
	{"policy delete", []string{"hizo policy delete train"}},
	{"pipeline delete", []string{"hizo pipeline delete ml/train --yes"}},
	{"upstream delete", []string{"hizo upstream delete ml/warehouse"}},
	{"lease role delete", []string{"hizo lease role delete ml/trainer"}},
	{"rotation delete", []string{"hizo rotation delete ml/db --force"}},
	{"cluster status", []string{"hizo cluster status"}},
	{"cluster members", []string{"hizo cluster members"}},
	{"cluster autopilot show", []string{"hizo cluster autopilot show"}},
	{"cluster autopilot set", []string{"hizo cluster autopilot set --clean-up-after 72h"}},
	{"cluster correct-time", []string{"hizo cluster correct-time --reason 'wrong NTP server'"}},
	{"cluster schedule set", []string{"hizo cluster schedule set vaults --every 90d"}},
	{"cluster schedule list", []string{"hizo cluster schedule list"}},
	{"cluster rotate", []string{"hizo cluster rotate certificates"}},
	{"cluster transfer-leader", []string{"hizo cluster transfer-leader"}},
	{"cluster demote", []string{"hizo cluster demote n3"}},
	{"cluster promote", []string{"hizo cluster promote n3"}},
	{"cluster quarantine", []string{"hizo cluster quarantine n3"}},
	{"cluster remove", []string{"hizo cluster remove n3"}},
	{"cluster attest", []string{"hizo cluster attest n4 --roots vendors.pem"}},
	{"cluster approve", []string{"hizo cluster approve n4"}},
	{"context init", []string{"hizo context init ml/train"}},
	{"context list", []string{"hizo context list"}},
	{"context use", []string{"hizo context use prod"}},
	{"context delete", []string{"hizo context delete prod"}},
	{"logout", []string{"hizo logout"}},
}

// examplesOf returns the examples of a command, or nil.
func examplesOf(n *kong.Node) []string {
	path := n.Path()
	for _, e := range examples {
		if e.command == path {
			return e.lines
		}
	}
	return nil
}

// addExamples puts the examples into the help texts of their commands.
func addExamples(n *kong.Node) {
	if lines := examplesOf(n); lines != nil {
		n.Detail = "Examples:\n\n  " + strings.Join(lines, "\n  ") // kong does not wrap indented lines
	}
	for _, c := range n.Children {
		addExamples(c)
	}
}

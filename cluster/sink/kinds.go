package sink

// Kinds returns the supported kinds of sinks by their user-visible names.
func Kinds() map[string]Kind {
	return map[string]Kind{
		"file":    NewFile,
		"s3":      NewS3,
		"syslog":  NewSyslog,
		"relp":    NewRELP,
		"https":   NewHTTPS,
		"splunk":  NewSplunk,
		"elastic": NewElastic,
		"loki":    NewLoki,
		"otlp":    NewOTLP,
	}
}

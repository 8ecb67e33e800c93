package sink

// Kinds returns the kinds of sinks by the name that people type.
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

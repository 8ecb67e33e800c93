package web

// routes registers all screens and their actions.
func (h *handler) routes() {
	h.loginRoutes()
	h.secretRoutes()
	h.pipelineRoutes()
	h.ssoRoutes()
	h.sessionRoutes()
	h.linkRoutes()
	h.accountRoutes()
	h.nowRoutes()
	h.identityRoutes()
	h.logRoutes()
	h.clusterRoutes()
}

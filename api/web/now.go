package web

func (h *handler) nowRoutes() {
	h.screen("/", screen{template: "now", load: loadNow})
}

func loadNow(*request) (page, error) {
	return page{Title: "Now", Question: "What waits for a person?"}, nil
}

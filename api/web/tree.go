package web

import (
	"slices"
	"strings"

	"golang.org/x/net/html"
	"golang.org/x/net/html/atom"
)

// The Content Security Policy forbids scripts to parse HTML. The server therefore parses the output
// of its templates, and sends the script a JSON tree.

// renderTree renders a template, and returns an element that has the result as its children.
func (h *handler) renderTree(name string, data any) (*html.Node, error) {
	text, err := h.render(name, data)
	if err != nil {
		return nil, err
	}
	root := &html.Node{Type: html.ElementNode, Data: "div", DataAtom: atom.Div}
	nodes, err := html.ParseFragment(strings.NewReader(string(text)), root)
	for _, n := range nodes {
		root.AppendChild(n)
	}
	return root, err
}

// treeOf returns an element as [tag, {attribute: value}, children...]. A child is such a list, or a
// text.
func treeOf(n *html.Node) []any {
	attributes := make(map[string]string, len(n.Attr))
	for _, a := range n.Attr {
		attributes[a.Key] = a.Val
	}
	if attributes["name"] == requestField {
		delete(attributes, "value") // the request ID differs in each render; the script generates its own
	}
	return append([]any{n.Data, attributes}, childrenOf(n)...)
}

func childrenOf(n *html.Node) (children []any) {
	for child := range n.ChildNodes() {
		switch child.Type {
		case html.TextNode:
			children = append(children, child.Data)
		case html.ElementNode:
			children = append(children, treeOf(child))
		}
	}
	return children
}

// liveParts returns the trees of the outermost elements that have data-live.
func liveParts(n *html.Node) (parts []any) {
	if slices.ContainsFunc(n.Attr, func(a html.Attribute) bool { return a.Key == "data-live" }) {
		return []any{treeOf(n)}
	}
	for child := range n.ChildNodes() {
		parts = append(parts, liveParts(child)...)
	}
	return parts
}

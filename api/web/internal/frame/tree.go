package frame

import (
	"slices"
	"strings"

	"golang.org/x/net/html"
	"golang.org/x/net/html/atom"
)

// The Content Security Policy does not allow scripts to parse HTML. The server therefore parses the
// output of its templates, and sends the page's script a JSON tree.

// renderTree renders a template, and returns the parsed HTML as the children of a new element.
func (h *Handler) renderTree(name string, data any) (*html.Node, error) {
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

// treeOf returns an element as [tag, {attribute: value}, children...]. Each child is either another
// such list or a string.
func treeOf(n *html.Node) []any {
	attributes := make(map[string]string, len(n.Attr))
	for _, a := range n.Attr {
		attributes[a.Key] = a.Val
	}
	if attributes["name"] == requestField {
		// Drop the request ID, because it differs in every render and would make the form look
		// changed. The page's script generates its own request ID.
		delete(attributes, "value")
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

// liveParts returns the outermost elements that have a data-live attribute, in the format of
// treeOf.
func liveParts(n *html.Node) (parts []any) {
	if slices.ContainsFunc(n.Attr, func(a html.Attribute) bool { return a.Key == "data-live" }) {
		return []any{treeOf(n)}
	}
	for child := range n.ChildNodes() {
		parts = append(parts, liveParts(child)...)
	}
	return parts
}

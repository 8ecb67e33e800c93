package browser

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
)

var pictures = flag.Bool("pictures", false, "write the screenshots of docs/web")

// SetViewport sets the tab's width in pixels, and its color scheme, which is "light" or "dark".
func (p *Page) SetViewport(width int, scheme string) {
	p.t.Helper()
	p.CDP("Emulation.setDeviceMetricsOverride", object{
		"width": width, "height": 720, "deviceScaleFactor": 1, "mobile": false,
	}, nil)
	p.CDP("Emulation.setScrollbarsHidden", object{"hidden": true}, nil)
	p.CDP("Emulation.setEmulatedMedia", object{
		"features": []object{{"name": "prefers-color-scheme", "value": scheme}},
	}, nil)
}

// Screenshot takes screenshots at two widths in both color schemes. With the -pictures flag, it
// writes one to docs/web. If the SHOTS environment variable names a directory, it writes them to
// that directory as PNG files.
func (p *Page) Screenshot(name string) {
	p.t.Helper()
	dirs := map[string]string{}
	if *pictures && p.t.Name() == "TestPictures" { // only TestPictures writes images for the docs
		dirs["webp"] = "../../docs/web"
	}
	if dir := os.Getenv("SHOTS"); dir != "" {
		dirs["png"] = dir
	}
	for format, dir := range dirs {
		must(p.t, os.MkdirAll(dir, 0o755))
		// Replace the random name of the cluster's directory, which is meaningless in a screenshot.
		p.Eval(`for (const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT); texts.nextNode(); )
			texts.currentNode.data = texts.currentNode.data.replaceAll(`+jsString(p.c.Dir)+`, "hizo-dev")`, nil)
		for _, width := range []int{360, 1280} {
			for _, scheme := range []string{"dark", "light"} {
				if format == "webp" && (width != 1280 || scheme != "light") {
					continue // the documentation shows only this variant
				}
				p.SetViewport(width, scheme)
				// The sidebar and dialogs are as high as the window, so make the window as high as the content.
				var height int
				p.Eval(`scrollTo(0, 0), Math.min(2400, Math.max(720, document.querySelector("dialog:modal")?.scrollHeight + 48 ||
					document.documentElement.scrollHeight))`, &height)
				p.CDP("Emulation.setDeviceMetricsOverride", object{
					"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false,
				}, nil)
				var shot struct{ Data []byte }
				p.CDP("Page.captureScreenshot", object{"format": format, "quality": 85}, &shot)
				must(p.t, os.WriteFile(fmt.Sprintf("%s/%s-%d-%s.%s", dir, name, width, scheme, format),
					shot.Data, 0o644))
			}
		}
	}
}

// The pinned version of the accessibility checker axe-core, and the SHA-256 of its axe.min.js.
const (
	axeVersion = "4.14.1"
	axeSHA256  = "29348999450cdf2849a8e70b7912fc2da85a849da39c0d0d5394f51d4a9ed95c"
)

// axeSource downloads the axe-core npm package once, without installing it, and returns its
// JavaScript source. The code runs only in the browser.
var axeSource = sync.OnceValues(func() (string, error) {
	const dir = "../../build/tools"
	archive := filepath.Join(dir, "axe-core-"+axeVersion+".tgz")
	if _, err := os.Stat(archive); err != nil {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return "", err
		}
		if out, err := exec.Command("npm", "pack", "--ignore-scripts", "--prefer-offline", "--pack-destination", dir,
			"axe-core@"+axeVersion).CombinedOutput(); err != nil {
			return "", fmt.Errorf("download axe-core: %w\n%s", err, out)
		}
	}
	source, err := exec.Command("tar", "-xzOf", archive, "package/axe.min.js").Output()
	if sum := fmt.Sprintf("%x", sha256.Sum256(source)); err == nil && sum != axeSHA256 {
		return "", fmt.Errorf("axe.min.js in %s has the SHA-256 %s, not %s", archive, sum, axeSHA256)
	}
	return string(source), err
})

// Axe fails the test for each accessibility violation that axe-core finds with its default rules.
func (p *Page) Axe() {
	p.t.Helper()
	source, err := axeSource()
	must(p.t, err)
	if p.read("typeof axe") == "undefined" {
		p.Eval(source, nil)
	}
	var found []string
	p.Eval(`axe.run({preload: false, resultTypes: ["violations"]}).then(r => r.violations.map(v =>
		v.id + ", " + v.nodes.length + " times: " + v.nodes[0].html + "\n" + v.nodes[0].failureSummary))`, &found)
	for _, text := range found {
		p.t.Errorf("axe-core at %s: %s", p.URL(), text)
	}
}

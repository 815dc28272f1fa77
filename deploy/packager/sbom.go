package main

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"net/url"
	"strings"
	"time"

	cdx "github.com/CycloneDX/cyclonedx-go"
)

// sbom lists the modules that the linker recorded in the binary, in CycloneDX format.
func (r *release) sbom(b *binary) ([]byte, error) {
	product := component(module, "v"+r.version.String())
	product.Type = cdx.ComponentTypeApplication
	product.Licenses = &cdx.Licenses{{License: &cdx.License{ID: licence}}}
	product.Hashes = &[]cdx.Hash{{Algorithm: cdx.HashAlgoSHA256, Value: fmt.Sprintf("%x", sha256.Sum256(b.data))}}
	parts := []cdx.Component{component("stdlib", strings.TrimPrefix(b.info.GoVersion, "go"))}
	refs := []string{parts[0].BOMRef}
	for _, d := range b.info.Deps {
		c := component(d.Path, d.Version)
		c.Properties = &[]cdx.Property{{Name: "go.sum", Value: d.Sum}}
		parts = append(parts, c)
		refs = append(refs, c.BOMRef)
	}
	bom := cdx.NewBOM()
	bom.Metadata = &cdx.Metadata{Timestamp: r.time.Format(time.RFC3339), Component: &product}
	bom.Components = &parts
	bom.Dependencies = &[]cdx.Dependency{{Ref: product.BOMRef, Dependencies: &refs}}
	var buf bytes.Buffer
	err := cdx.NewBOMEncoder(&buf, cdx.BOMFileFormatJSON).SetPretty(true).EncodeVersion(bom, cdx.SpecVersion1_5)
	return buf.Bytes(), err
}

func component(name, version string) cdx.Component {
	purl := "pkg:golang/" + name + "@" + url.QueryEscape(version)
	return cdx.Component{BOMRef: purl, PackageURL: purl, Type: cdx.ComponentTypeLibrary, Name: name, Version: version}
}

// Package clientfile reads the files with which people already reach their clusters: the properties of Java clients and
// of kcat, JAAS files, and the files of MirrorMaker 2. It translates them into Lockstep's settings, and names what it
// can't translate. Each file may have at most 1 MiB.
//
// properties.go and jaas.go have the syntax, and settings.go looks values up. cluster.go, tls.go and sasl.go translate
// one cluster's login, and mirrormaker.go a flow.
package clientfile

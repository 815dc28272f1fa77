// Package clientfile reads the files with which users already connect to their clusters: the properties of Java clients and of kcat, JAAS
// files, and the files of MirrorMaker 2. It translates them into Lockstep's settings, and lists the settings that it can't translate. Each
// file may have at most 1 MiB.
//
// properties.go and jaas.go parse the files, and settings.go looks values up. cluster.go, tls.go and sasl.go translate the login at one
// cluster. mirrormaker.go translates one replication flow of MirrorMaker.
package clientfile

package testkafka

import "path/filepath"

// JDK returns the command of a program of the JDK, such as java or javac, for a Kafka version. Kafka before 3.9 gets Java 17, because its
// logins call Subject.getSubject, which throws since Java 23. Newer versions get the Java that is on the PATH.
func JDK(version, program string) string {
	major, minor := versionOf(version)
	if major > 3 || (major == 3 && minor >= 9) {
		return program
	}
	found, _ := filepath.Glob("/usr/lib/jvm/*-17-*/bin/" + program) // the pattern is valid
	if len(found) == 0 {
		// Elsewhere, the user provides java17 and javac17. If they are missing, the error names them.
		return program + "17"
	}
	return found[0]
}

// Package install tests each way to install Lockstep, with the steps that a user takes. The tests build a release, install it outside the
// checkout, mirror between real brokers, upgrade the release, and remove it. `make test-install` runs the tests. They have the build tag
// "install", because they need root and the programs of .ci/install-tools.
package install

package slow

import "os"

// LimitSeeds makes chubbytest.Simulate run one seed, unless the environment chooses the seeds. The step
// "services" of .ci/run runs more.
func LimitSeeds() {
	if os.Getenv("CHUBBYTEST_SEEDS") == "" {
		os.Setenv("CHUBBYTEST_SEEDS", "1")
	}
}

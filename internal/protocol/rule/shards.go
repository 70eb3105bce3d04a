package rule

// These are the names of two keys directly below the path of a recipes.Shards. "chubby import"
// recognizes the plan by them. Instances of different releases share the keys, so never rename one.
const (
	ShardsPlan    = "plan"    // the file that gives each part to an instance
	ShardsPlanner = "planner" // the election whose leader writes the plan
)

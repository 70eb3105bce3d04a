# The settings of every Nomad agent. The script "host" fills in the address, and chooses the role.
# Nomad must look for nothing outside the cluster: no update, cloud metadata, Consul or Vault.
data_dir             = "/var/lib/nomad"
disable_update_check = true
advertise { http = "ADDRESS", rpc = "ADDRESS", serf = "ADDRESS" }
consul { auto_advertise = false, server_auto_join = false, client_auto_join = false }
telemetry { collection_interval = "60s" } # Collecting statistics each second takes CPU time.

client {
  network_interface = "eth0"
  cpu_total_compute = 8000 # Nomad cannot measure every virtual CPU.
  template { nomad_retry { attempts = 0 } } # as the example asks
  options {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist"     = "docker"
  }
}

# There is no registry from which a deleted image could be pulled again.
plugin "docker" { config { gc { image = false } } }

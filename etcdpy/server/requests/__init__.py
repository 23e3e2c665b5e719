"""What clients can request from a member.

member_api              the interface that the services of the client port call
logins                  checks and hashes passwords in a worker thread
caller_queue            a fair queue for logins and TLS handshakes
membership_changes      adds, removes, updates and promotes members
downgrade               validates, enables or cancels a downgrade
lease_lists             lists all leases, or the keys of one, in steps
"""

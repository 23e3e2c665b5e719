# Turns on the continuous backup in kubeadm's static pod. deploy/kubeadm/README.md has the steps.
#
# The URL and its volume are in one patch, so that a member never archives into its container's own file system.
spec:
  containers:
  - name: etcd
    env:
    - name: ETCD_BACKUP_URL
      value: file:///mnt/etcd-backup/archive
    volumeMounts:
    - name: etcd-backup
      mountPath: /mnt/etcd-backup
      mountPropagation: HostToContainer
  volumes:
  - name: etcd-backup
    hostPath:
      path: /mnt/etcd-backup
      type: DirectoryOrCreate

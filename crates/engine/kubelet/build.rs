//! Compiles the interfaces of device plugins, DRA drivers and pod resources with protox, so that no protoc is needed.

/// What a plugin says of a container's devices is remembered with its pod.
const REMEMBERED: [&str; 4] = ["ContainerAllocateResponse", "Mount", "DeviceSpec", "CdiDevice"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = "../../../proto";
    let files = [
        "deviceplugin/v1beta1/api.proto",
        "dra/v1/api.proto",
        "dra/v1beta1/api.proto",
    ];
    for file in files {
        println!("cargo:rerun-if-changed={root}/{file}");
    }
    let descriptors = protox::compile(files, [root])?;
    let mut builder = tonic_prost_build::configure().btree_map(".");
    for message in REMEMBERED {
        let derives = "#[derive(serde::Serialize, serde::Deserialize)]";
        builder = builder.type_attribute(format!(".v1beta1.{message}"), derives);
    }
    builder.compile_fds(descriptors)?;

    // Its package is called `v1`, so it gets a directory of its own.
    let file = "podresources/v1/api.proto";
    println!("cargo:rerun-if-changed={root}/{file}");
    let out = std::path::Path::new(&std::env::var("OUT_DIR")?).join("podresources");
    std::fs::create_dir_all(&out)?;
    tonic_prost_build::configure()
        .out_dir(out)
        .compile_fds(protox::compile([file], [root])?)?;
    Ok(())
}
